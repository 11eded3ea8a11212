"""Reads what can still be read of databases and logs, without changing them.

`rescue/evidence.py` defines the terms, and `judging/` draws the conclusions.
"""
