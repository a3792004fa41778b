"""The tests, in the same packages as the source. `interop/` runs third-party clients."""
