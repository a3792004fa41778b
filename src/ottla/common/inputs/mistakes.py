"""The likely mistakes of `ottla produce`, by their consequence. `--allow` and the reference use this table."""

from enum import Enum


class Mistake(Enum):
    """A member's value says what would happen, and gives examples."""

    EXTRA_ROW = "A row that is no data becomes a record, such as a row of totals, of units or of column names"
    LOST_ROW = "A row of data is taken for the header, and so is not sent"
    WRONG_FORMAT = "The input is split in the wrong places, as when a CSV file or a JSON array is sent line by line"
    LOST_FIELDS = "A part of each record is lost, such as an unknown field of `--input json`, or the keys of an export"
    CHANGED_VALUE = "Consumers get another value than you meant, such as a time in 1970, or a number as text"
    WRONG_SCHEMA = "The records have no schema, or another one than the topic's consumers expect"
    EARLY_DELETION = "The topic's retention deletes the records within minutes, because they are too old or too many"
    MISSED_KEY = "A record for a compacted topic goes to another partition than the value that it should replace"
    SILENT_LOSS = "The topic may reject a record, and `--acks 0` would not report that"
    INTERNAL_TOPIC = "The records can corrupt the offsets, transactions or schemas in an internal topic"

    def __str__(self) -> str:
        return self.name.lower().replace("_", "-")
