"""The handlers of requests about images and templates."""
