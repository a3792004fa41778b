"""The child process that runs test brokers, beyond the reach of whatever a test patches."""
