"""Moved to `miniraft/view/records.py`."""

from miniraft.view.records import (
    MAX_RECORDS,
    MAX_SHOWN,
    History,
    Record,
    answer_record,
    event_record,
    milliseconds,
    process_record,
    raft_record,
    request_record,
    shortened,
)

__all__ = [
    "MAX_RECORDS",
    "MAX_SHOWN",
    "History",
    "Record",
    "answer_record",
    "event_record",
    "milliseconds",
    "process_record",
    "raft_record",
    "request_record",
    "shortened",
]
