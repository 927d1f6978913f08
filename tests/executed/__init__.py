"""Measures which statements of the product a campaign executes, in all of its processes."""
