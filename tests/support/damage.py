"""Simulates corruption on disk."""


def damage_value(path, value):
    """Flips a bit in every occurrence of a value in a file, which may be in use."""
    with path.open("r+b") as file:
        while (offset := file.read().find(value)) >= 0:
            file.seek(offset)
            file.write(bytes([value[0] ^ 1]))
            file.flush()
            file.seek(0)  # a commit may have copied the page meanwhile
