"""`ottla serve`: its options and settings, the ports of its child processes, and its reports to a supervisor."""
