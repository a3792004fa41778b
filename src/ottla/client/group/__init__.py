"""A consumer's own membership of its group and its committed offsets, for the classic and consumer protocols.

`admin/groups.py` describes and changes groups from outside.
"""
