"""The former names of `miniraft.datadir.directory`."""

from miniraft.datadir.directory import DataDirectory as DataFolder
from miniraft.datadir.directory import DataDirectoryError as DataFolderError
from miniraft.datadir.layout import FORMAT, INCOMING_PREFIX, TRANSFER_SUFFIX

__all__ = ["FORMAT", "INCOMING_PREFIX", "TRANSFER_SUFFIX", "DataFolder", "DataFolderError"]
