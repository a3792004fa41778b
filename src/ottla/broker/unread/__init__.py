"""Records that groups have not read: keeping them for required groups, and reporting their loss to all groups."""
