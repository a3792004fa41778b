"""Regular expressions from other people: RE2's syntax, linear matching time and bounded size."""
