"""Client settings from properties files and profiles."""
