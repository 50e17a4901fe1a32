"""All routes of buckets and objects."""

from ringstead.api.console.buckets import access, browser, objects, replication, rules, settings, uploads, website

routes = (
    *browser.routes,
    *objects.routes,
    *uploads.routes,
    *access.routes,
    *rules.routes,
    *replication.routes,
    *settings.routes,
    *website.routes,
)
