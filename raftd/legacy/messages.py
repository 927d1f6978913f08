"""The ``kv`` commands and results of release 0.1a, whose field numbers were later reused.

They are built at run time in a separate descriptor pool, so that clients cannot import them and
changes to the current ``kv.proto`` cannot affect how old entries are read.
"""

from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto
_SCALARS: Final = {
    "bytes": _Field.TYPE_BYTES,
    "bool": _Field.TYPE_BOOL,
    "uint64": _Field.TYPE_UINT64,
}

# Each field: type, name, number, and its oneof if it is in one.
_MESSAGES: Final = {
    "Pair": (
        "bytes key 1",
        "bytes value 2",
        "uint64 create_revision 3",
        "uint64 mod_revision 4",
        "uint64 version 5",
    ),
    "Put": ("bytes key 1", "bytes value 2", "bool prev_kv 3"),
    "Delete": ("bytes key 1", "bool prev_kv 2"),
    "DeleteRange": ("bytes key 1", "bytes range_end 2", "bool prefix 3"),
    "CompareAndSwap": (
        "bytes key 1",
        "bool absent 2 expect",
        "uint64 mod_revision 3 expect",
        "bytes value 4 expect",
        "bool present 7 expect",
        "bytes put 5 then",
        "bool delete 6 then",
    ),
    "Command": (
        "Put put 1 command",
        "Delete delete 2 command",
        "DeleteRange delete_range 3 command",
        "CompareAndSwap cas 4 command",
    ),
    "Result": (
        "uint64 revision 1",
        "bool succeeded 2",
        "uint64 deleted 3",
        "Pair prev 4",
        "Pair current 5",
    ),
}


def _classes() -> dict[str, Any]:
    file = descriptor_pb2.FileDescriptorProto(name="kv.proto", package="old", syntax="proto3")
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        oneofs: list[str] = []
        for kind, field_name, number, *oneof in map(str.split, fields):
            field = message.field.add(name=field_name, number=int(number))
            field.label = _Field.LABEL_OPTIONAL
            field.type = _SCALARS.get(kind, _Field.TYPE_MESSAGE)
            if kind not in _SCALARS:
                field.type_name = f".old.{kind}"
            if oneof:
                if oneof[0] not in oneofs:
                    oneofs += oneof
                    message.oneof_decl.add(name=oneof[0])
                field.oneof_index = oneofs.index(oneof[0])
    found = message_factory.GetMessages([file], descriptor_pool.DescriptorPool())
    return {name: found[f"old.{name}"] for name in _MESSAGES}


_CLASSES: Final = _classes()
Pair: Final = _CLASSES["Pair"]
Command: Final = _CLASSES["Command"]
Result: Final = _CLASSES["Result"]
