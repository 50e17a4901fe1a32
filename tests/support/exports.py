"""Reading a whole disk through any driver."""

from scheduler.drivers.hypervisor import Hypervisor, ImageFormat


async def exported(pool: Hypervisor, disk_id: str, image_format: ImageFormat = "raw") -> bytes:
    """A disk's bytes."""
    async with pool.export_disk(disk_id, image_format) as pieces:
        return b"".join([piece async for piece in pieces])
