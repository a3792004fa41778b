"""What users type, and read back: times, records as JSON, and input that is probably a mistake."""
