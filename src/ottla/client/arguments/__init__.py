"""Checks the arguments of public calls, and converts their accepted forms."""
