"""The simulated servers, disks and network on which the real members run."""
