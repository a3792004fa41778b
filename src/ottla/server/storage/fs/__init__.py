"""File system access: local files, links, the descriptor cache, the read-only overlay and delayed deletion."""
