"""Chooses the data directory in the container image, so that a volume mounted for another image is used.

Unless --data-dir is an absolute path, each image has its own place for the data:

    this one      /var/lib/miniraft/data; with a command, NAME.etcd in /var/lib/miniraft
    Bitnami's     /bitnami/etcd/data
    etcd's        NAME.etcd in /var/lib/etcd; in older releases, in /

A member uses the place that has data, or else the first one that is on a volume.
"""

from __future__ import annotations

import os
import re
from dataclasses import replace
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from miniraft.datadir.layout import BUILT_NAME, is_etcds_directory
from miniraft.server.config.checks import ConfigError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.server.config.checks import Warnings
    from miniraft.server.config.settings import ServerConfig

DEFAULT_COMMAND_VARIABLE = "MINIRAFT_DEFAULT_COMMAND"  # set by `server/image.py`

# Relative to the container's root
_HOME = "var/lib/miniraft"
_BITNAMI_HOME = "bitnami/etcd"
_BITNAMI_CONFIG_FILE = "opt/bitnami/etcd/conf/etcd.yaml"  # its image ignores an etcd.conf.yml there
_ETCD_HOMES = ("var/lib/etcd", "")
# No image looks here by itself, but many Compose files mount their volume here.
_USUAL_MOUNTS = ("etcd-data", "etcd_data", "var/etcd", "etcd", "data")


class Storage(Enum):
    """What a directory is stored on."""

    VOLUME = auto()
    MEMORY = auto()
    CONTAINER = auto()


class Contents(Enum):
    """Whose data a directory has."""

    NOTHING = auto()
    ETCD = auto()
    OWN_OR_UNREADABLE = auto()


class Place(NamedTuple):
    """A possible data directory."""

    base: Path  # what a relative --wal-dir is relative to
    path: Path
    storage: Storage
    contents: Contents


def choose(places: Sequence[Place]) -> Place:
    """Returns the place to use. The first is this image's own. Raises ConfigError if it is ambiguous."""
    own = places[0]
    # Up to 0.10, the image wrote here beside etcd's volume. What etcd left there is older.
    if own.contents is Contents.OWN_OR_UNREADABLE and own.storage is Storage.VOLUME:
        return own
    occupied = [place for place in places if place.contents is not Contents.NOTHING]
    if len(occupied) > 1:
        raise ConfigError(
            f"found more than one data directory: {', '.join(str(place.path) for place in occupied)}",
            "give the absolute path of the right one in ETCD_DATA_DIR or --data-dir",
        )
    return occupied[0] if occupied else min(places, key=lambda place: place.storage.value)


class Container:
    """The files and mounts of the container in which the member runs."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._mounts = _read_mounts(root)

    def refuse_unread_config_file(self) -> None:
        """Raises ConfigError if a configuration file is mounted for Bitnami's image.

        Reading it unasked would discard all flags and variables, including the data directory in use.
        """
        file = self._root / _BITNAMI_CONFIG_FILE
        if os.path.lexists(file):
            raise ConfigError(
                f"{file} would be ignored: only Bitnami's image looks for a configuration file there",
                f"remove it, or set ETCD_CONFIG_FILE={file}, which replaces all other settings",
            )

    def place_data(self, config: ServerConfig, warnings: Warnings, *, has_command: bool) -> ServerConfig:
        """Returns the configuration with the directories to use. Raises ConfigError."""
        places = self._places(config, has_command=has_command)
        chosen = choose(places)
        if chosen.contents is Contents.NOTHING and not config.data_dir:
            self._refuse_unnamed_data()
        for place in places:
            if place.path != chosen.path and place.contents is not Contents.NOTHING:
                warnings.add(f"using {chosen.path}, not the data in {place.path}", cause="unused-data")
        wal_dir = config.wal_dir and str(chosen.base / config.wal_dir)
        config = replace(config, data_dir=str(chosen.path), wal_dir=wal_dir)
        if chosen.storage is not Storage.VOLUME:
            self._warn_of_no_volume(config.data_dir, warnings)
        elif wal_dir and self._storage(Path(wal_dir)) is not Storage.VOLUME:
            self._warn_of_no_volume(wal_dir, warnings)
        return config

    def _places(self, config: ServerConfig, *, has_command: bool) -> list[Place]:
        """Returns the possible data directories, beginning with this image's own."""
        home = self._root / _HOME
        name = config.data_directory
        as_written = self._place(Path.cwd(), name)
        has_default_directory = not has_command and not config.data_dir
        if Path(name).is_absolute() or (Path.cwd() != home and not has_default_directory):
            return [as_written]  # the user has chosen it
        others = [self._place(self._root / base, name) for base in _ETCD_HOMES]
        own = as_written
        if not config.data_dir:
            default = self._place(Path.cwd(), home / "data")
            bitnami = self._place(Path.cwd(), self._root / _BITNAMI_HOME / "data")
            if has_default_directory:
                is_for_bitnami = (
                    bitnami.storage is not Storage.CONTAINER and default.contents is Contents.NOTHING
                )
                own = bitnami if is_for_bitnami else default
            others = [default, bitnami, as_written, *others]
        for mount in self._mounted(_USUAL_MOUNTS):
            place = self._place(mount, name)
            if os.access(mount, os.W_OK) or os.path.lexists(place.path):  # or it may be for certificates
                others.append(place)
        places = {own.path: own}
        for place in others:
            if place.storage is not Storage.CONTAINER:
                places.setdefault(place.path, place)
        return list(places.values())

    def _place(self, base: Path, name: str | Path) -> Place:
        path = base / name
        return Place(base, path, self._storage(path / "member"), _contents(path))

    def _storage(self, path: Path) -> Storage:
        real = Path(os.path.realpath(path))
        mounts = (self._mounts[above] for above in (real, *real.parents) if above in self._mounts)
        return next(mounts, Storage.CONTAINER)

    def _mounted(self, names: Sequence[str]) -> list[Path]:
        return [self._root / name for name in names if self._storage(self._root / name) is Storage.VOLUME]

    def _data_volumes(self) -> list[Path]:
        return self._mounted((_HOME, _BITNAMI_HOME, *_ETCD_HOMES, *_USUAL_MOUNTS))

    def _refuse_unnamed_data(self) -> None:
        """Raises ConfigError if a volume is itself a data directory, beside which a member would be empty."""
        for volume in self._data_volumes():
            if os.path.lexists(volume / "member"):
                raise ConfigError(
                    f"the volume at {volume} is a data directory, but no setting names it",
                    f"set ETCD_DATA_DIR={volume}, or another path to start without its keys",
                )

    def _warn_of_no_volume(self, directory: str, warnings: Warnings) -> None:
        alternatives = "".join(f", or move it to the volume at {path}" for path in self._data_volumes()[:1])
        warnings.add(
            f"{directory} is on no volume: its data is lost when the container is removed or recreated",
            cause="no-volume",
            fix=f"mount a volume that contains it{alternatives}",
        )


def _read_mounts(root: Path) -> dict[Path, Storage]:
    """Returns the mount points below the root. `Path.is_mount` would miss a bind mount of the same device."""
    mounts = {}
    for line in os.fsdecode((root / "proc/self/mounts").read_bytes()).splitlines():
        _, escaped, file_system, *_ = line.split(" ")
        point = re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), escaped)
        if point != "/":
            mounts[root / point.lstrip("/")] = Storage.MEMORY if file_system == "tmpfs" else Storage.VOLUME
    return mounts


def _contents(directory: Path) -> Contents:
    try:
        # An interrupted restore or migration has moved `member` aside.
        if not any(entry.name.startswith(("member", BUILT_NAME)) for entry in directory.iterdir()):
            return Contents.NOTHING
        return Contents.ETCD if is_etcds_directory(directory) else Contents.OWN_OR_UNREADABLE
    except (FileNotFoundError, NotADirectoryError):
        return Contents.NOTHING
    except OSError:
        return Contents.OWN_OR_UNREADABLE
