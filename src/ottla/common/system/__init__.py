"""What Ottla needs from the operating system and the interpreter: system calls, files, randomness and CPU time."""
