"""The real client in the simulation, driven by applications that the seed writes."""
