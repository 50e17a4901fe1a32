"""All routes of buckets and objects."""

from ringstead.api.console.buckets import (
    access,
    browser,
    bucket_users,
    objects,
    replication,
    rules,
    settings,
    uploads,
    website,
)

routes = (
    *browser.routes,
    *objects.routes,
    *uploads.routes,
    *access.routes,
    *bucket_users.routes,
    *rules.routes,
    *replication.routes,
    *settings.routes,
    *website.routes,
)
