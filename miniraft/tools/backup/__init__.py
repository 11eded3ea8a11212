"""`miniraft backup`: `retention` decides which backups are kept, and `targets` stores them."""
