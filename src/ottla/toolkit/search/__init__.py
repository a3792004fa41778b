"""Read bounded ranges of a topic, and decode and filter their records, for the console and the command line."""
