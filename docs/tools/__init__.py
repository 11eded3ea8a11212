"""Builds the documentation site from `docs/` and the source code: `make docs`."""
