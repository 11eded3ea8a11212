"""The parts of `miniraft backup`: which backups are kept, and the places that keep them."""
