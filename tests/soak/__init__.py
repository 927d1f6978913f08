"""The soak: a long mixed load, under which memory, descriptors and disk must level off."""
