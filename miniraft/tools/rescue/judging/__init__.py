"""Decides what the evidence means. Nothing here does I/O: records come through iterators."""
