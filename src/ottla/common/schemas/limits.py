"""Bounds on schemas and values, so that none can stall a process or exhaust its memory or stack."""

from typing import Final

MAX_SCHEMA_BYTES: Final = 1 << 20
"""The size of one schema's text."""

MAX_TOTAL_BYTES: Final = 4 << 20
"""The size of a schema with everything that it references."""

MAX_DEPTH: Final = 100
"""Nesting in a schema's text."""

MAX_NAME_LENGTH: Final = 500
"""An Avro type's full name, or a JSON schema's URI. Nested definitions repeat it."""

MAX_REFERENCES: Final = 500
"""The schemas that one schema references, directly or not."""

MAX_REFERENCE_DEPTH: Final = 32
"""The length of a chain of references."""

MAX_COMPARISON_STEPS: Final = 200_000
"""The pairs of types that one compatibility check may compare."""

MAX_VALUE_DEPTH: Final = 128
"""Nesting in a key or value."""

MAX_EXPANSION: Final = 100_000
"""The values or steps that a schema may add to those which a key or value pays for with its own size."""

MAX_VALUE_BYTES: Final = 64 << 20
"""The size to which defaults may grow a key or value."""
