"""What happened in a cluster, and its two renderings: a page for the browser and a screen for the terminal."""
