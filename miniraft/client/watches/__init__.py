"""Watches that resume after a failure, and the local copy of a range that they keep up to date."""
