"""A bucket's versioning, object lock, encryption, quota, tags and access log."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from xml.etree.ElementTree import tostring

from proxy.access.actions import Action
from proxy.conversion.progress import BucketConversions
from proxy.s3.xml import document, element
from proxy.store.bucket_settings.object_lock import BucketLock
from proxy.store.bucket_settings.quota_limits import Quota
from proxy.store.bucket_settings.settings import ENABLED, SUSPENDED
from proxy.store.policies.policy import StoragePolicy
from proxy.store.quotas.usage import bucket_usage
from proxy.store.storage_classes.policy_table import name_of
from ring.layout_plan import ring_layout
from ringstead.api.console.buckets.bucket import Bucket, bucket_of, client_of
from ringstead.api.console.buckets.client import BucketClient
from ringstead.api.console.buckets.copies import tags_in
from ringstead.api.console.buckets.website import website_facts
from ringstead.api.console.frame.routes import MEMBER, SIGNED_IN, Routes
from ringstead.api.console.frame.view import Badge, Beside, Cell, Done, Facts, Field, Form, Link, Meter, Page
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import pairs, pairs_field
from ringstead.settings.sizes import exact_size, size_text

routes = Routes()

LOCK_MODES: Final = {
    "": "None",
    "GOVERNANCE": "Governance: the project can lift it",
    "COMPLIANCE": "Compliance: nobody can lift it",
}
_ENCRYPTIONS: Final = {"": "None", "AES256": "SSE-S3: the cluster's key", "aws:kms": "SSE-KMS: a named key"}


def tagging(tags: Mapping[str, str]) -> bytes:
    content = "".join(f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags.items())
    return document("Tagging", f"<TagSet>{content}</TagSet>")


async def set_versioning(s3: BucketClient, on: bool) -> None:
    """Enable or suspend versioning. Enabling takes five seconds."""
    status = element("Status", ENABLED if on else SUSPENDED)
    await s3.ask("PUT", "", {"versioning": ""}, document("VersioningConfiguration", status))


async def encrypts_all(visit: Visit) -> bool:
    """Whether the cluster encrypts all new objects. Raises Unavailable."""
    return await visit.backend.store.keys.cluster_default.is_on()


def policy_text(visit: Visit, policy: StoragePolicy | None) -> str:
    layout = policy.layout if policy else ring_layout(visit.backend.cluster.ring)
    warning = ", lost with a zone" if policy and not policy.zone_safe else ""
    scheme = "erasure coding " if layout.data_count > 1 else ""
    return f"{name_of(policy)}: {scheme}{layout}{warning}"


@routes.page("/buckets/settings", "Settings", SIGNED_IN)
async def show(visit: Visit) -> Page:
    bucket = (await bucket_of(visit)).require(Action.LIST_BUCKET)
    settings, cards = bucket.settings, list[Facts]()

    def card(title: str, facts: Mapping[str, Cell], action: Action, path: str) -> None:
        cards.append(Facts(title, facts, bucket.button(action, path, "Edit")))

    card("Quota", await _usage(bucket), Action.MANAGE_BUCKET, "/buckets/quota")
    cards.append(Facts("Storage policy", await _storage(bucket)))
    if bucket.may(Action.GET_BUCKET_VERSIONING):
        state = Badge("on", "good") if settings.versioning == ENABLED else Badge(settings.versioning.lower() or "off")
        card("Versioning", {"State": state}, Action.PUT_BUCKET_VERSIONING, "/buckets/versioning")
    if bucket.may(Action.GET_BUCKET_OBJECT_LOCK_CONFIGURATION):
        lock = settings.object_lock or BucketLock()
        default = lock.mode and f"{lock.mode.lower()}, {lock.years or lock.days} {'years' if lock.years else 'days'}"
        state = Badge("on", "good") if settings.object_lock else Badge("off")
        facts: dict[str, Cell] = {"State": state, "Default retention": default}
        card("Object lock", facts, Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION, "/buckets/lock")
    if bucket.may(Action.GET_ENCRYPTION_CONFIGURATION):
        mode, key = _encryption(bucket)
        facts = {"New objects": (_ENCRYPTIONS[mode], key)}
        if not mode and await encrypts_all(visit):
            facts = {"New objects": (_ENCRYPTIONS["AES256"], "as all objects of this cluster")}
        card("Encryption", facts, Action.PUT_ENCRYPTION_CONFIGURATION, "/buckets/encryption")
    if bucket.may(Action.GET_BUCKET_TAGGING):
        tags = tags_in(await client_of(visit).setting("tagging"))
        card("Tags", tags or {"No tags": ""}, Action.PUT_BUCKET_TAGGING, "/buckets/tags")
    if bucket.may(Action.GET_BUCKET_LOGGING):
        to, prefix, _ = await _logging(visit)
        facts = (
            {"Written to": Link(f"{to}/{prefix}", "/buckets/browse", {"bucket": to})} if to else {"State": Badge("off")}
        )
        card("Access log", facts, Action.PUT_BUCKET_LOGGING, "/buckets/logging")
    if bucket.may(Action.GET_BUCKET_WEBSITE):
        card("Website", await website_facts(bucket), Action.PUT_BUCKET_WEBSITE, "/buckets/website")
    buttons = bucket.button(Action.DELETE_OBJECT, "/buckets/empty") + bucket.button(
        Action.DELETE_BUCKET, "/buckets/delete"
    )
    return bucket.page([Beside(cards)], buttons)


async def _storage(bucket: Bucket) -> dict[str, Cell]:
    store = bucket.visit.backend.store
    facts: dict[str, Cell] = {"New objects": policy_text(bucket.visit, bucket.settings.storage_policy)}
    conversion = await BucketConversions(store).of_bucket(bucket.settings)
    if conversion is not None:
        text = f"{conversion.share:.0%} converted, {conversion.state(store.now_us())}"
        facts["Older objects"] = "converted" if conversion.finished else Meter(conversion.share, text, progress=True)
    return facts


async def _usage(bucket: Bucket) -> dict[str, Cell]:
    settings = bucket.settings
    used = await bucket_usage(bucket.visit.backend.store.containers, settings.account, settings.container)
    bytes_max, count_max = settings.quota or Quota()
    size, count = size_text(used.size_bytes), f"{used.object_count:,}"
    facts: dict[str, Cell] = {"Size": f"{size}, no limit", "Objects": f"{count}, no limit"}
    if bytes_max is not None:
        facts["Size"] = Meter(used.size_bytes / max(1, bytes_max), f"{size} of {size_text(bytes_max)}")
    if count_max is not None:
        facts["Objects"] = Meter(used.object_count / max(1, count_max), f"{count} of {count_max:,}")
    return facts


def _encryption(bucket: Bucket) -> tuple[str, str]:
    found = bucket.settings.encryption
    return (found.default.mode.value, found.default.key_id) if found else ("", "")


async def _quota_form(visit: Visit) -> Form:
    bytes_max, count_max = (await bucket_of(visit)).require(Action.LIST_BUCKET).settings.quota or Quota()
    size = Field("size", "Size", value=exact_size(bytes_max), help="Such as 500 GiB.")
    count = Field("objects", "Objects", "number", value="" if count_max is None else str(count_max))
    return Form(
        [size, count],
        "Empty means no limit. Older versions and unfinished uploads count towards the quota.",
        submit="Save",
    )


@routes.action("/buckets/quota", "Set quota", MEMBER, form=_quota_form)
async def set_quota(visit: Visit) -> Done:
    size = visit.text("size", "") and str(visit.size_bytes("size"))
    count = visit.text("objects", "") and str(visit.integer("objects", most=1 << 62))
    bucket = await bucket_of(visit)
    await bucket.post_to_swift({"x-container-meta-quota-bytes": size, "x-container-meta-quota-count": count})
    return Done("Saved the quota")


async def _versioning_form(visit: Visit) -> Form:
    on = (await bucket_of(visit)).require(Action.GET_BUCKET_VERSIONING).settings.versioning == ENABLED
    help_text = "Turning it on takes five seconds. Turning it off keeps the versions that exist."
    return Form([Field("on", "Keep versions", "checkbox", value=on, help=help_text)], submit="Save")


@routes.action("/buckets/versioning", "Set versioning", MEMBER, form=_versioning_form)
async def versioning(visit: Visit) -> Done:
    bucket = (await bucket_of(visit)).require(Action.PUT_BUCKET_VERSIONING)
    if visit.flag("on") or bucket.settings.versioning:
        await set_versioning(client_of(visit), visit.flag("on"))
    return Done(f"Versioning is {'on' if visit.flag('on') else 'off'}")


async def _lock_form(visit: Visit) -> Form:
    bucket = (await bucket_of(visit)).require(Action.GET_BUCKET_OBJECT_LOCK_CONFIGURATION)
    lock = bucket.settings.object_lock or BucketLock()
    fields = [
        Field("mode", "Retention of new versions", "select", value=lock.mode, choices=LOCK_MODES),
        Field("period", "Period", "number", value=str(lock.years or lock.days or 30)),
        Field(
            "unit", "Unit", "select", value="Years" if lock.years else "", choices={"Days": "days", "Years": "years"}
        ),
    ]
    intro = "Object lock needs versioning. Once it is on, neither can be turned off."
    return Form(fields, intro, submit="Save" if bucket.settings.object_lock else "Turn on for good")


@routes.action("/buckets/lock", "Set object lock", MEMBER, form=_lock_form)
async def set_lock(visit: Visit) -> Done:
    content = element("ObjectLockEnabled", ENABLED)
    if mode := visit.choice("mode", LOCK_MODES, ""):
        period = element(visit.choice("unit", ("Days", "Years")), str(visit.integer("period")))
        content += f"<Rule><DefaultRetention>{element('Mode', mode)}{period}</DefaultRetention></Rule>"
    await client_of(visit).ask("PUT", "", {"object-lock": ""}, document("ObjectLockConfiguration", content))
    return Done("Saved the object lock")


async def _encryption_form(visit: Visit) -> Form:
    mode, key = _encryption((await bucket_of(visit)).require(Action.GET_ENCRYPTION_CONFIGURATION))
    fields = [
        Field("mode", "Encrypt new objects with", "select", value=mode, choices=_ENCRYPTIONS),
        Field("kms_key", "Name of the key", value=key, help="For SSE-KMS only."),
    ]
    return Form(fields, "Existing objects stay as they are.", submit="Save")


@routes.action("/buckets/encryption", "Set encryption", MEMBER, form=_encryption_form)
async def set_encryption(visit: Visit) -> Done:
    s3, mode, key = client_of(visit), visit.choice("mode", _ENCRYPTIONS, ""), visit.text("kms_key", "")
    if not mode:
        await s3.ask("DELETE", "", {"encryption": ""})
        if await encrypts_all(visit):
            return Done("New objects are encrypted with the cluster's key, as all objects of this cluster")
        return Done("New objects are not encrypted by default")
    default = element("SSEAlgorithm", mode) + (element("KMSMasterKeyID", key) if key and mode == "aws:kms" else "")
    rule = f"<ApplyServerSideEncryptionByDefault>{default}</ApplyServerSideEncryptionByDefault>"
    if (before := (await bucket_of(visit)).settings.encryption) and before.blocks_customer_keys:
        rule += "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>"
    await s3.ask("PUT", "", {"encryption": ""}, document("ServerSideEncryptionConfiguration", f"<Rule>{rule}</Rule>"))
    return Done("New objects are encrypted")


async def _tags_form(visit: Visit) -> Form:
    return Form([pairs_field("tags", "Tags", tags_in(await client_of(visit).setting("tagging")))], submit="Save")


@routes.action("/buckets/tags", "Edit tags", MEMBER, form=_tags_form)
async def set_tags(visit: Visit) -> Done:
    tags = pairs(visit, "tags")
    await client_of(visit).ask("PUT" if tags else "DELETE", "", {"tagging": ""}, tagging(tags) if tags else b"")
    return Done("Saved the tags")


async def _logging(visit: Visit) -> tuple[str, str, str]:
    """Bucket, prefix, and the XML of the key format."""
    status = (await client_of(visit).ask("GET", "", {"logging": ""})).xml
    key_format = "".join(tostring(one, "unicode") for one in status.iter("TargetObjectKeyFormat"))
    return status.findtext("*/TargetBucket", ""), status.findtext("*/TargetPrefix", ""), key_format


async def _logging_form(visit: Visit) -> Form:
    to, prefix, _ = await _logging(visit)
    fields = [
        Field("to", "Bucket for the log", value=to, help="Leave empty to turn the log off."),
        Field("prefix", "Prefix", value=prefix if to else f"{visit.exact('bucket')}/"),
    ]
    return Form(fields, "The log has a line for each request to this bucket.", submit="Save")


@routes.action("/buckets/logging", "Set access log", MEMBER, form=_logging_form)
async def set_logging(visit: Visit) -> Done:
    to, (*_, key_format) = visit.text("to", ""), await _logging(visit)
    target = element("TargetBucket", to) + element("TargetPrefix", visit.text("prefix", "")) + key_format
    content = to and f"<LoggingEnabled>{target}</LoggingEnabled>"
    await client_of(visit).ask("PUT", "", {"logging": ""}, document("BucketLoggingStatus", content))
    return Done(f"The access log is {'on' if to else 'off'}")
