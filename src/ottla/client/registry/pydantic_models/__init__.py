"""Pydantic models as keys and values. `writer.py` and `reader.py` are the entry points; see docs/design/models.md.

Pydantic is optional, so only `model_types.py` may be imported before a program has passed a model.
"""

from ottla.lazy_exports import lazy_exports

# Serializers that a release has pickled look for these classes here.
__getattr__ = lazy_exports(__name__, {"ModelReader": "reader", "ModelWriter": "writer"})
