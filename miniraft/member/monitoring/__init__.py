"""What a member records for metrics and for viewers. No decision depends on it."""
