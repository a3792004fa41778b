"""The pages, one module per section. `ottla.console.app` maps URLs to them."""
