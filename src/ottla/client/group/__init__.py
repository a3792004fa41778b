"""Group membership and committed offsets, for the classic and consumer protocols."""
