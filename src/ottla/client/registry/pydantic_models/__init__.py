"""Pydantic models as keys and values. `writer.py` and `reader.py` are the entry points; see docs/design/models.md.

Pydantic is optional, so only `model_types.py` may be imported before a program has passed a model.
"""
