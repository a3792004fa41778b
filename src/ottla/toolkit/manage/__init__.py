"""What an operator asks before and after a change: why a group lags, what a change would lose, and what is wrong.

The command line and the console share these checks, so that both give the same answer.
"""
