"""The headers of responses from `http.client`."""


def response_headers(response):
    """Returns the headers by lower-case name."""
    return {name.lower(): value for name, value in response.getheaders()}
