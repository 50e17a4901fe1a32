"""The S3 dialect: a request in, the operation that it means, a response out.

    host and path -> bucket and key (names)   query -> operation (routing)   signature -> user (authentication)
    operation -> response                      errors of every kind -> S3 errors

Before an operation starts the bucket has been found, with its settings, and its caller may do there what it does
(`access`). It runs once, in the account that has the bucket.

Invariants:
- No operation runs for somebody who may not. Form uploads carry their signature in the form, and ask for themselves.
- What a request asks for is done or refused: parameters (`routing`) and headers (`known_headers`) that nobody here knows are
  refused before anything happens.
- Whatever the store raises, the answer is one that S3 clients parse, and has x-amz-request-id.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from functools import partial

from proxy.access.authorization import Action, Refused, authorize, owned
from proxy.access.operations import NEEDS
from proxy.audit.requests import RequestAudit
from proxy.http import stages
from proxy.http.message import (
    BodyTimeout,
    BodyTooLarge,
    Handler,
    HeaderList,
    MalformedBody,
    Request,
    Response,
    parse_query,
)
from proxy.identity.identity import Identity
from proxy.networks import parse_networks
from proxy.s3.access import BucketAccess, access_denied, action_of, check_initial_settings, prefix_of
from proxy.s3.audit import record_change
from proxy.s3.authentication import Authenticator
from proxy.s3.body.checksums import HashPool
from proxy.s3.body_facts import read_ahead
from proxy.s3.buckets.access_logging import AccessLogging
from proxy.s3.buckets.acls import AclOperations
from proxy.s3.buckets.buckets import Buckets
from proxy.s3.buckets.cors import BucketCors
from proxy.s3.buckets.encryption import DefaultEncryption
from proxy.s3.buckets.inventory import InventorySettings
from proxy.s3.buckets.lifecycle import Lifecycle
from proxy.s3.buckets.notifications import Notifications
from proxy.s3.buckets.object_lock import ObjectLocks
from proxy.s3.buckets.policies import Policies
from proxy.s3.buckets.subresources import Subresources
from proxy.s3.buckets.versioning import Versioning
from proxy.s3.buckets.website import WebsiteSettings
from proxy.s3.call import ANONYMOUS, Call, Operation
from proxy.s3.errors import S3Error, error_response, from_store_error
from proxy.s3.objects.attributes import Attributes
from proxy.s3.objects.completion import Completion
from proxy.s3.objects.copying import Copying
from proxy.s3.objects.deletes import Deletes
from proxy.s3.objects.guarded_headers import without_guarded
from proxy.s3.objects.import_queries import answer_query
from proxy.s3.objects.importing import admit_import
from proxy.s3.objects.multipart import Multipart
from proxy.s3.objects.objects import Objects, check_version
from proxy.s3.objects.post import Posting
from proxy.s3.objects.replicas import Replicas
from proxy.s3.objects.upload_admission import UploadAdmission
from proxy.s3.objects.upload_store import UploadStore
from proxy.s3.request.encryption import ENCRYPTION_HEADERS, check_encryption
from proxy.s3.request.headers import object_headers
from proxy.s3.request.imports import IMPORT, QUERY
from proxy.s3.request.known_headers import check_known
from proxy.s3.request.names import split_target
from proxy.s3.request.other_apis import OTHER_APIS, refuse_other_api
from proxy.s3.request.query_headers import split_query
from proxy.s3.request.replicas import REPLICA_HEADER
from proxy.s3.request.routing import choose_operation
from proxy.s3.request.unknown_hosts import UnknownHosts
from proxy.s3.settings import S3Settings
from proxy.s3.slow import SlowAnswers
from proxy.s3.views import run_in_repository
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.cors import CACHEABLE, vary_by_origin
from proxy.store.model import NotModified, StoreError
from proxy.store.store import ObjectStore
from storage_node.timestamp import wall_clock_us
from storage_node.wire.shares import PROJECT

_NO_PARAMETERS: Mapping[str, str] = {}
_ABOUT_NAMES = ("CreateBucket", "DeleteBucket")
"""Their bucket may be an object, where the host name holds the bucket (see `unknown_hosts`)."""
_EXPECTED_OWNER = b"x-amz-expected-bucket-owner"
_CACHED_REFUSALS = (405, 501)
"""Caches may keep these (RFC 9110, section 15.1), and they are given before the bucket's CORS rules are known."""
SERVER = (b"server", b"Ringstead")


class S3App:
    """The S3 dialect of one process.

    `pool` hashes large bodies (one of its own, if none is given), `now_us` is the wall clock in microseconds,
    `random_bytes` gives so many random bytes. `operations` are those of packages above this one (proxy.sites.s3_api).
    `watch` wraps the handler of a batch's entries, so that each has its own events and its line in the bucket's log.
    `meter` counts those entries for usage reports.
    """

    def __init__(
        self,
        store: ObjectStore,
        identity: Identity,
        settings: S3Settings = S3Settings(),  # noqa: B008 (frozen)
        *,
        pool: HashPool | None = None,
        now_us: Callable[[], int] = wall_clock_us,
        random_bytes: Callable[[int], bytes] = os.urandom,
        operations: Mapping[str, Operation] | None = None,
        audit: RequestAudit | None = None,
        watch: Callable[[Handler], Handler] = lambda handler: handler,
        meter: Callable[[str, str, int, int], None] = lambda *_: None,
    ) -> None:
        self._audit = audit
        self._handle_entry = watch(self.handle)
        self._meter = meter
        self._settings = settings
        self._store = store
        registry = BucketNames(store, now_us)
        self._access = BucketAccess(store, registry)
        self._replicas = Replicas(store, self._access)
        self._unknown_hosts = UnknownHosts(store, registry, settings)
        self._authenticator = Authenticator(identity, settings, pool or HashPool(), now_us)
        self._customer_key_networks = parse_networks(settings.customer_key_http_networks)
        self._posting = Posting(store, identity, registry, now_us, self._customer_key_networks)
        uploads = UploadStore(store, settings, now_us, random_bytes)
        self._upload_admission = UploadAdmission(store, registry, uploads)
        buckets = Buckets(store, registry, uploads, settings)
        self._cors = BucketCors(store, registry, identity)
        self._with_cors = store.containers.with_cors
        self._default_cors = store.default_cors
        objects = Objects(store, int(settings.lifecycle_day_s * 1_000_000))
        slow = SlowAnswers(store, settings)
        copying = self._copying = Copying(store, registry, slow)
        multipart = Multipart(store, uploads, copying, slow, settings)
        self._operations: dict[str, Operation] = {
            **Subresources(store, settings.settle_s).operations(),
            **AclOperations(store).operations(),
            **self._cors.operations(),
            **DefaultEncryption(store, settings.settle_s).operations(),
            **Lifecycle(store, settings.lifecycle_archives_small_objects).operations(),
            **AccessLogging(store).operations(),
            **InventorySettings(store).operations(),
            **Notifications(store, settings.settle_s).operations(),
            **WebsiteSettings(store).operations(),
            **Policies(store, settings.settle_s).operations(),
            **Versioning(store, settings.settle_s).operations(),
            **ObjectLocks(store, settings.settle_s, now_us).operations(),
            "AbortMultipartUpload": multipart.abort,
            "CompleteMultipartUpload": Completion(store, uploads, multipart, slow).complete,
            "CopyObject": copying.copy_object,
            "CreateBucket": buckets.create_bucket,
            "CreateMultipartUpload": multipart.create,
            "DeleteBucket": buckets.delete_bucket,
            "DeleteObject": objects.delete_object,
            "DeleteObjects": Deletes(store, settings).delete_objects,
            "GetBucketLocation": buckets.get_location,
            "GetObject": objects.get_object,
            "GetObjectAttributes": Attributes(store, settings).get_attributes,
            "HeadBucket": buckets.head_bucket,
            "HeadObject": objects.head_object,
            "ListBuckets": buckets.list_buckets,
            "ListMultipartUploads": multipart.list_uploads,
            "ListObjects": buckets.list_v1,
            "ListObjectsV2": buckets.list_v2,
            "ListParts": multipart.list_parts,
            "PutObject": objects.put_object,
            "UploadPart": multipart.upload_part,
            "UploadPartCopy": multipart.upload_part_copy,
            **(operations or {}),
        }
        self._id_2 = (b"x-amz-id-2", settings.host_id.encode())

    async def handle(self, request: Request) -> Response:
        """Answer one request. Raises only `ClientDisconnected`, `trio.Cancelled`, and what is our own defect."""
        bucket = key = b""
        try:
            bucket, key = split_target(request.headers.get(b"host"), request.path, self._settings.host_suffixes)
            response = await self._respond(request, bucket, key)
        except S3Error as error:
            response = self._error(request, error)
        except NotModified as unmodified:
            response = Response(304, without_guarded(object_headers(unmodified.info, False)))
        except StoreError as error:
            response = self._error(request, from_store_error(error, bucket.decode(), key.decode()))
        except MalformedBody as error:
            response = self._error(request, S3Error("IncompleteBody", str(error), close=True))
        except BodyTooLarge:
            response = self._error(request, S3Error("EntityTooLarge", close=True))
        except BodyTimeout:
            response = self._error(request, S3Error("RequestTimeout", close=True))
        if not key and self._audit is not None:
            record_change(self._audit, request, bucket, response)
        headers: HeaderList = response.headers
        if b"origin" in request.headers and request.method != "OPTIONS":
            await self._cors.expose(request, bucket, headers)
        elif (bucket in self._with_cors or self._default_cors.rules) and request.method in CACHEABLE:
            self._cors.vary(request, bucket, headers)
        headers.append((b"x-amz-request-id", request.transaction_id.encode()))
        headers.append(self._id_2)
        headers.append(SERVER)
        return response

    async def run(self, call: Call) -> Response:
        """Run an operation for a user whom the caller has authenticated, if they may. Raises S3Error, StoreError."""
        await self._admit_with_all_keys(call)
        return await self._operations[call.operation](call)

    def _error(self, request: Request, error: S3Error) -> Response:
        resource = request.path.decode("latin-1")
        response = error_response(error, request.method, resource, request.transaction_id, self._settings.host_id)
        if error.status in _CACHED_REFUSALS and request.method in CACHEABLE:
            vary_by_origin(response.headers)
        return response

    async def _respond(self, request: Request, bucket: bytes, key: bytes) -> Response:
        headers: Mapping[bytes, bytes] = request.headers
        method = request.method
        if method == "OPTIONS":
            return await self._cors.preflight(request, bucket)
        if request.path.startswith(OTHER_APIS) and (refusal := refuse_other_api(request)) is not None:
            return refusal
        parameters, signed = _NO_PARAMETERS, True
        if request.query:
            parameters, headers = split_query(parse_query(request.query), headers)
            signed = b"authorization" in headers or b"Signature=" in request.query
        operation = choose_operation(method, bucket, key, parameters, b"x-amz-copy-source" in headers, signed)
        check_known(headers, operation)
        if not ENCRYPTION_HEADERS.isdisjoint(headers):
            check_encryption(request, operation, headers, self._customer_key_networks)
        if operation == "PostObject":
            if REPLICA_HEADER in headers:
                from proxy.s3.objects.replica_batches import receive_batch  # only proxies load the HTTP parser

                call = await self._authenticator.authenticate(request, operation, bucket, key, parameters, headers)
                return await receive_batch(call, self._handle_entry, self._meter)
            return await self._posting.post_object(request, bucket)
        run = self._operations.get(operation)
        if run is None:
            raise S3Error("NotImplemented", f"{operation} is not implemented.")
        call = await self._authenticator.authenticate(request, operation, bucket, key, parameters, headers)
        if request.in_cohort:
            await stages.enter(stages.AUTHORIZE)
        if "versionId" in parameters:
            check_version(call)
        needs = NEEDS[operation]
        action = needs.action_for(call.version) if parameters else needs.action
        settings = None
        if call.user is not ANONYMOUS:
            request.caller = call.user
            settings = owned(self._store, call.user, call.account, bucket, action, key, call)
        if (
            settings is None
            or operation in _ABOUT_NAMES
            or _EXPECTED_OWNER in headers
            or ((settings.policy or call.user.iam) and not needs.is_plain(headers))
        ):
            await self._admit_with_all_keys(call)
            if call.settings.repository or call.user.repository:
                run = partial(run_in_repository, self._store, run=run)
        else:
            call.settings = settings
        if IMPORT in headers:
            if QUERY in headers:
                return await answer_query(self._store, self._access, call)
            await admit_import(self._store, self._access, call)
        request.account = call.account
        PROJECT.set(call.account)
        if REPLICA_HEADER in headers:
            return await self._replicas.receive(call, run)
        if request.in_cohort and operation != "PutObject":  # which has more to do before it calls the store
            await stages.enter(stages.OPERATE)
        return await run(call)

    async def _admit_with_all_keys(self, call: Call) -> None:
        """`_admit`, with the condition keys whose values are not in the request's head."""
        needs = NEEDS[call.operation]
        if needs.from_body:
            try:
                await self._admit(call)
            except S3Error as error:
                if not isinstance(error.__cause__, Refused) or error.__cause__.final:
                    raise
            await read_ahead(call)
        if needs.from_upload:
            await self._upload_admission.admit(call, self._admit)
        elif needs.from_source:
            await self._copying.admit(call, self._admit)
        else:
            await self._admit(call)

    async def _admit(self, call: Call) -> None:
        """Find the bucket, and whether the caller may do this there. Raises S3Error, AccountDeleted, Unavailable."""
        action = action_of(call.operation, call.parameters)
        if call.operation in _ABOUT_NAMES:
            await self._unknown_hosts.check_change(call)
        if action is Action.CREATE_BUCKET or not call.bucket:
            await self._store.ensure_account(call.account, stale=action is not Action.CREATE_BUCKET)
            try:
                call.settings = await authorize(self._store, call.who, action, call.account, call.bucket)
                if call.user.iam is not None and call.bucket:
                    await check_initial_settings(self._store, call)
            except Refused as refused:
                raise access_denied(refused) from refused
        else:
            try:
                call.settings = await self._access.admit_operation(
                    call.who, call.operation, call.bucket, call.key, prefix_of(call), call.version
                )
            except S3Error as error:
                if error.code == "NoSuchBucket":
                    await self._unknown_hosts.check(call)
                raise
            call.account = call.settings.account
        await self._access.check_owner(call.headers.get(_EXPECTED_OWNER), call.user, call.account)
