"""Moved to `miniraft/view/`. These modules keep the earlier names."""
