"""Corrupt frames, batches and files, made from good ones: no crash, no hang, no memory beyond what came.

With the unit tests each target runs for a moment, to keep the fuzzer itself in order; `make fuzz` and the soak give it
longer (`FUZZ_SECONDS` for each target). `SEED` sets the seed of the first round, which is otherwise random.

Code that refuses everything would survive any corruption. So each test also requires that a valid input is accepted.
"""
