"""The pages, one module per section. `ottla.server.console.app` maps URLs to them."""
