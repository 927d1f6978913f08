"""The simulated event loop does what asyncio's own code expects of one."""

from tests.simulation.engine.engine import TurnLoop


def test_a_callback_for_the_next_turn_can_be_cancelled():
    # `asyncio.timeout_at` relies on it when its deadline has already passed.
    loop, called = TurnLoop(0.0), []
    loop.call_soon(called.append, "cancelled").cancel()
    loop.call_soon(called.append, "kept")
    loop.turn(0.0)
    assert called == ["kept"]
