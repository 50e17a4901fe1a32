"""All routes of buckets and objects."""

from ringstead.api.console.buckets import access, browser, objects, rules, settings, uploads, website

routes = (
    *browser.routes,
    *objects.routes,
    *uploads.routes,
    *access.routes,
    *rules.routes,
    *settings.routes,
    *website.routes,
)
