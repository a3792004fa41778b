"""Which log directory stores each partition, and moves between log directories."""
