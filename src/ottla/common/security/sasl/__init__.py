"""SASL mechanisms as state machines over bytes, and their configuration."""
