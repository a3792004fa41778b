"""Transactions (KIP-98, KIP-890): the coordinator on `__transaction_state`, and the partition leader's side."""
