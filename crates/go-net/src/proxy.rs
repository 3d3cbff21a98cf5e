//! `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, by the rules of Go's package `httpproxy`.

use std::{fmt, net::IpAddr};

use http::{Uri, uri::Authority};
use ipnet::IpNet;

/// The proxies that an environment names.
#[derive(Clone, Default)]
pub struct Proxies {
    http: Option<String>,
    https: Option<String>,
    no_proxy: String,
}

impl Proxies {
    /// Reads the variables through `variable`, in upper case or else in lower case.
    pub fn new(variable: impl Fn(&str) -> Option<String>) -> Self {
        let get = |name: &str| {
            let values = [variable(name), variable(&name.to_lowercase())];
            values
                .into_iter()
                .flatten()
                .find(|value| !value.trim().is_empty())
        };
        Self {
            http: get("HTTP_PROXY"),
            https: get("HTTPS_PROXY"),
            no_proxy: get("NO_PROXY").unwrap_or_default().to_lowercase(),
        }
    }

    /// Uses `proxy` for the schemes that have none.
    pub fn with_default(self, proxy: Option<&str>) -> Self {
        let default = || proxy.map(str::to_owned);
        Self {
            http: self.http.or_else(default),
            https: self.https.or_else(default),
            no_proxy: self.no_proxy,
        }
    }

    /// The URL of the proxy for a request. `None`: connect directly.
    pub fn for_url(&self, url: &Uri) -> Option<String> {
        let (proxy, default_port) = match url.scheme_str()? {
            "https" => (self.https.as_deref()?, 443),
            _ => (self.http.as_deref()?, 80),
        };
        let (host, port) = (url.host()?.to_lowercase(), url.port_u16().unwrap_or(default_port));
        let mut exceptions = self.no_proxy.split(',');
        if is_loopback(&host) || exceptions.any(|entry| covers(entry.trim(), &host, port)) {
            return None;
        }
        let scheme = if proxy.contains("://") { "" } else { "http://" };
        Some(format!("{scheme}{}", proxy.trim()))
    }
}

/// The URL of a proxy may contain a password.
impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxies").finish_non_exhaustive()
    }
}

/// Whether the host of a URL is this machine.
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || address(host).is_some_and(|address| address.is_loopback())
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Whether an entry of `NO_PROXY` applies to a server.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    if let Some(network) = entry.parse().ok().or_else(|| address(entry).map(IpNet::from)) {
        return address(host).is_some_and(|address| network.contains(&address));
    }
    let Ok(entry) = entry.trim_start_matches('*').parse::<Authority>() else {
        return false;
    };
    let name = entry.host();
    let is_host = if address(host).is_some() {
        address(host) == address(name)
    } else {
        host == name || host.ends_with(&format!(".{}", name.trim_start_matches('.')))
    };
    is_host && entry.port_u16().is_none_or(|only| only == port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_are_those_of_go() {
        for (no_proxy, url, is_direct) in [
            ("", "https://api.corp.test", false),
            ("", "http://api.corp.test", true),
            ("", "https://localhost:6443", true),
            ("", "https://[::1]:6443", true),
            ("proxy.test", "https://api.corp.test", false),
            ("a,*", "https://api.corp.test", true),
            (", API.corp.test ,", "https://api.corp.test:6443", true),
            ("corp.test", "https://api.corp.test", true),
            ("corp.test", "https://megacorp.test", false),
            ("*.corp.test", "https://api.corp.test", true),
            (".corp.test", "https://corp.test", false),
            ("corp.test:443", "https://corp.test", true),
            ("corp.test:443", "https://corp.test:6443", false),
            ("10.0.0.0/8", "https://10.1.2.3:6443", true),
            ("10.1.2.3:6443", "https://10.1.2.3:6443", true),
            ("2.3", "https://10.1.2.3", false),
            ("fd00::1", "https://[fd00::1]:6443", true),
        ] {
            let proxies = Proxies::new(|name| match name {
                "https_proxy" => Some("proxy.test:3128".to_owned()),
                "NO_PROXY" => Some(no_proxy.to_owned()),
                _ => None,
            });
            let expected = (!is_direct).then_some("http://proxy.test:3128");
            assert_eq!(
                proxies.for_url(&url.parse().unwrap()).as_deref(),
                expected,
                "{no_proxy} {url}"
            );
        }
    }
}
