"""An embedded member beside PySyncObj: `python -m benchmarks.embed`."""
