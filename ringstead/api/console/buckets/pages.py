"""All routes of buckets and objects."""

from ringstead.api.console.frame.routes import Routes
from ringstead.api.core.discovery import routes_beside

routes = tuple(route for table in routes_beside(__name__, Routes) for route in table)
