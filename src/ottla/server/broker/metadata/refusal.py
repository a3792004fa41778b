"""The error for metadata that this version cannot load."""


class MetadataRefused(Exception):
    """The metadata has an unsupported feature level, an unknown record or an inconsistency.

    Raised while loading, before anything is written. The message is for the operator.
    """
