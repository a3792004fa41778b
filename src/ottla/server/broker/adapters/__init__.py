"""Topic access for the lite and Jafka protocols, which use values instead of record batches."""
