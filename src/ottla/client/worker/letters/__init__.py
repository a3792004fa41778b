"""Dead letters: which records are bad, how they are stored, and their replay."""
