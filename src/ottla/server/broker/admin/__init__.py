"""Administrative operations, logger levels and client telemetry."""
