"""Decides what is wrong with the files and what can be saved. `rescue/evidence.py` defines the terms.

Nothing here does I/O: records come through iterators.
"""
