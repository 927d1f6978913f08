"""Faults for the tests of embedded nodes."""

from raftwire.errors import AdminError, Code


def lose_the_answer(node, *, applied):
    """Make the outcome of the next proposal unknown; return a function that sends it late.

    With ``applied`` None the proposal is not sent, and the error ends the retries.
    """
    consensus = node._node._running().consensus
    propose, sent = consensus.propose, []

    def lossy(client, request_id, data, key, *rest):
        consensus.propose = propose
        sent.extend((data, key))
        if applied:
            propose(type(client)(), request_id, data, key, *rest)
        return AdminError(Code.TIMEOUT_UNKNOWN, "no answer", retryable=applied is not None)

    consensus.propose = lossy
    return lambda: node.propose(sent[0], key=sent[1])
