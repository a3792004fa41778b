"""Encoding, decoding and validation of record batches, without I/O.

`batch` is a view of a v2 batch, `validation` checks produced batches, `builder` creates batches, and `legacy` reads the
formats before Kafka 0.11.
"""
