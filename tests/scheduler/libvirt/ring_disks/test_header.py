"""The two files of a copy's header."""

import errno

import pytest

from scheduler.libvirt.ring_disks import header
from scheduler.libvirt.ring_disks.folder import CopyFiles


class TearingFiles(CopyFiles):
    """Its next write stores only garbage, and fails."""

    def write(self, name, offset, data):
        super().write(name, offset, b"torn" * 128)
        raise OSError(errno.EIO, "torn")


@pytest.mark.parametrize("damaged", header.NAMES)
def test_a_torn_write_spares_the_only_good_file(tmp_path, damaged):
    """A drive whose syncs fail can tear one file after the other."""
    files, tearing = CopyFiles(tmp_path), TearingFiles(tmp_path)
    header.save(files, header.Header(promised=3))
    files.write(damaged, 0, b"torn" * 128)

    with pytest.raises(OSError, match="torn"):
        header.save(tearing, header.Header(promised=4))
    assert header.load(files) == header.Header(promised=3)
    files.close()
    tearing.close()
