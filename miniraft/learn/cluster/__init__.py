"""`miniraft cluster`: runs a cluster on this machine, to watch how it reacts to failures."""
