"""Short scripted runs that crash at every file operation, and again at every operation of the recovery."""
