"""How a client lives in the program that uses it: event loops, threads, logging, generic classes and the exit."""
