"""Generates the pages of `docs/reference/` from the code. `make docs` writes them, and a test checks them."""
