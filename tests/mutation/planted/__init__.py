"""Runs the simulator with planted bugs, to prove that its checks detect them."""
