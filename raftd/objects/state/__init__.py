"""An object's state in memory, and the transaction in which a method changes it."""
