"""The drills. Each module here has one subclass of `Drill`, and gives it its name."""
