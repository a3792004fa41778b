"""File system access: system calls, the descriptor cache, the read-only overlay and delayed deletion."""
