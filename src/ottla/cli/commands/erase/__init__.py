"""`ottla topics erase`: remove all values of some keys from a compacted topic."""
