"""The largest cluster that Kubernetes supports, as a load: `python -m benchmarks.kubernetes`."""
