"""The `_schemas` topic: its records, the state that they replay to, and writing to it without a leader."""
