"""A deterministic simulation of the whole broker; see docs/design/simulation.md."""
