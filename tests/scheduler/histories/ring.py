"""The same histories in clouds that also have the ring, whose copies compete with other disks for the local SRs."""

from __future__ import annotations

from contextlib import suppress

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from scheduler.drivers.replication import RING, RING_SR
from scheduler.errors import ClaimStateError, Conflict, NoValidSr, QuotaExceeded
from scheduler.placement.claim import Batch, Claim, DiskShare
from scheduler.placement.request import Disk, VolumeRequest
from tests.scheduler.histories.blind import FULL
from tests.scheduler.histories.machine import QUOTAS, Histories
from tests.scheduler.histories.world import SEED, WHICH
from tests.scheduler.placement.naive import NaivePlacement
from tests.scheduler.placement.worlds import GIB, ring_clouds

RING_IDS = st.sampled_from([f"r{number}" for number in range(8)])


class RingHistories(Histories):
    """Volumes come to the ring through a scheduler, or blindly. They grow and go as all others do."""

    @initialize(cloud=ring_clouds(), quota=st.sampled_from(QUOTAS), full=FULL)
    def begin(self, cloud, quota, full):
        """As in all histories."""
        super().begin(cloud, quota, full)

    @rule(volume_id=RING_IDS, gib=st.sampled_from([1, 3, 8]), which=WHICH)
    def create_on_ring(self, volume_id, gib, which):
        """It is refused only if no three stores would do."""
        request = VolumeRequest(Disk(volume_id, gib * GIB, volume=True, storage=RING), "red")
        try:
            self.note(self.schedulers[which].book_volume(request, self.new_key()).change.claims)
        except (QuotaExceeded, ClaimStateError):
            return
        except NoValidSr:
            naive = NaivePlacement(self.hosts, self.srs, list(self.claims[which].all()), SEED, {})
            assert not self.knows_limits[which] or not naive.store_sets(gib * GIB)

    @rule(data=st.data(), volume_id=RING_IDS, gib=st.sampled_from([1, 6]), which=WHICH)
    def claim_copies_blindly(self, data, volume_id, gib, which):
        """In any three stores."""
        stores = data.draw(st.permutations([sr.sr_id for sr in self.srs if sr.is_store]))[:3]
        claim = Claim(volume_id, "red", None, (DiskShare(volume_id, RING_SR, gib * GIB, tuple(stores)),))
        with suppress(Conflict, QuotaExceeded, ClaimStateError):
            self.note(self.claims[which].commit(Batch(self.new_key(), (claim,))).claims)
