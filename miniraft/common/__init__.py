"""Small modules that every package may import. They import only each other and `miniraft.errors`."""
