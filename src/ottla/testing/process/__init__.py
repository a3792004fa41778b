"""The connection to the child process, which runs test brokers beyond the reach of whatever a test patches."""
