"""The data plane: commits, archives and restores the logs that this broker leads."""
