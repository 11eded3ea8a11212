"""An embedded member compared with PySyncObj: `python -m benchmarks.embed`."""
