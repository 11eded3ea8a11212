"""Reads what it can of a damaged database file, page by page."""
