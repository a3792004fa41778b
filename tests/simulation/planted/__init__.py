"""Faults that are planted in the source, to test that the simulation notices them."""
