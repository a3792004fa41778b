"""How a warning is worded: in whole sentences, with the harm first, and with "up to" before a count of offsets."""

from collections.abc import Iterable

from ottla.common.inputs.wording import count_text


def up_to(count: int | None, noun: str) -> str:
    """Word a count of offsets, some of which may hold no record. None stands for an unknown count."""
    if count is None:
        return f"an unknown number of {noun}s"
    return f"up to {count_text(count, noun)}" if count else count_text(0, noun)


def join_sentences(sentences: Iterable[str]) -> str:
    """Join sentences that have no full stop. The first one keeps its small letter, since it follows a label."""
    first, *others = list(sentences) or [""]
    return ". ".join([first, *(one[:1].upper() + one[1:] for one in others)])
