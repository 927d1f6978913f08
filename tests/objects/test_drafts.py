"""A draft and its copies have the order of a dict, and removals at an end cost the same."""

from itertools import islice

import pytest

from raftd.objects.format.tables import Draft, Table


def test_a_draft_and_its_copies_iterate_like_dicts(rng):
    for _ in range(200):
        model = {str(n): b"0" for n in range(rng.randrange(10))}
        draft, copies = Draft(Table(model.copy())), []
        for step in range(30):
            key = rng.choice([*list(model)[:1], *list(model)[-1:], str(rng.randrange(12))])
            match rng.choices(["delete", "put", "copy", "forget", "clear"], [20, 10, 5, 2, 1])[0]:
                case "delete":
                    draft.delete(key)
                    model.pop(key, None)
                case "put":
                    model[key] = b"%d" % step
                    draft.put(key, model[key])
                case "copy":
                    copies.append((draft.copy(), model.copy()))
                case "forget":
                    copies.clear()
                case "clear":
                    draft.clear()
                    model.clear()
            each, expected = rng.choice([(draft, model), *copies])
            order, count = rng.choice([iter, reversed]), rng.choice([1, 2, None])
            found = [(key, each.get(key)) for key in islice(order(each), count)]
            assert found == list(islice(order(expected.items()), count))
        assert list(draft.commit().rows.items()) == list(model.items())
        assert (list(draft), list(reversed(draft))) == (list(model), list(reversed(model)))


@pytest.mark.parametrize("order", [iter, reversed, lambda draft: iter(draft.copy())])
def test_removing_all_items_from_one_end_takes_linear_work(order):
    class Key(str):
        lookups = 0

        def __hash__(self):
            Key.lookups += 1
            return super().__hash__()

    draft = Draft(Table({Key(n): b"0" for n in range(500)}))
    writes = draft.writes
    while draft.size:
        draft.delete(next(order(draft)))
    assert Key.lookups < 20 * 500
    assert draft.copy().writes is writes
