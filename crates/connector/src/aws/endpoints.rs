//! The addresses of AWS's services. As in AWS's own tools, variables and profiles may name other servers in their place.

use super::places::{load_profile, load_settings};
use super::{Identity, Place, is_region};
use highwater_core::error::{Error, Result};
use reqsign_aws_v4::{Profile, SharedConfig};

impl Identity {
    /// The URL of `service` in `region`.
    pub(crate) fn endpoint(&self, service: &str, region: &str) -> Result<String> {
        if !is_region(region) {
            return Err(Error::invalid(format!("'{region}' is not the name of a region")));
        }
        let suffix = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        Ok(self.configured_endpoint(service).unwrap_or_else(|| format!("https://{service}.{region}.{suffix}")))
    }

    /// The server that is configured for S3, if a profile supplies the keys. Keys from elsewhere need not be meant for that profile's server.
    pub fn s3_endpoint_of_profile(&self) -> Option<String> {
        matches!(self.places().ok()?.first()?, Place::Profile(_)).then(|| self.configured_endpoint("s3"))?
    }

    fn configured_endpoint(&self, service: &str) -> Option<String> {
        // a malformed file must not stop an identity that takes nothing else from it
        let profile = load_profile(&self.host, self.profile.as_deref()).ok();
        let setting = |name: &str| profile.as_ref()?.get(name).filter(|text| !text.is_empty()).map(str::to_owned);
        let variable = |name: &str| self.host.variable(name);

        let ignores = variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS").or(setting("ignore_configured_endpoint_urls"));
        if ignores.is_some_and(|flag| flag.eq_ignore_ascii_case("true")) {
            return None;
        }
        variable(&format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase()))
            .or_else(|| variable("AWS_ENDPOINT_URL"))
            .or_else(|| nested_endpoint(self.load_services(&setting("services")?)?.get(service)?))
            .or_else(|| setting("endpoint_url"))
    }

    /// The section `[services name]` of the configuration file.
    fn load_services(&self, name: &str) -> Option<Profile> {
        // The library gives only profiles, but takes any section of a credentials file for one.
        let file = self.host.variable("AWS_CONFIG_FILE").unwrap_or_else(|| "~/.aws/config".to_owned());
        let section = SharedConfig::new().with_credentials_file(file).with_profile(format!("services {name}"));
        load_settings(&self.host, &section).ok()
    }
}

/// The `endpoint_url` among the `settings` of one service.
fn nested_endpoint(settings: &str) -> Option<String> {
    let mut pairs = settings.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == "endpoint_url").map(|(_, url)| url.trim().to_owned())
}

/// The region in the name of a host of AWS, which may be part of a URL.
pub(super) fn region_in_host(host: &str) -> Option<&str> {
    // The label of the service comes before or after it: c2.kafka.eu-west-1.amazonaws.com, or abc123.eu-west-1.rds.amazonaws.com.
    let (name, _) = host.split_once(".amazonaws.com")?;
    name.rsplit('.').take(2).find(|label| {
        let Some((words, number)) = label.rsplit_once('-') else { return false };
        number.parse::<u8>().is_ok() && words.contains('-') && !words.contains(|c: char| c.is_ascii_digit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_label_with_the_form_of_a_region_is_one() {
        for (host, region) in [
            ("b-1.shop.abc123.c2.kafka.eu-west-1.amazonaws.com:9098", Some("eu-west-1")),
            ("postgres://shop.abc123.us-gov-west-1.rds.amazonaws.com/shop", Some("us-gov-west-1")),
            ("shop.abc123.rds.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            ("shop-123.eu-west-1.elb.amazonaws.com", Some("eu-west-1")),
            ("shop-123.elb.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("my-shop-1.global-abc123.global.rds.amazonaws.com", None),
            ("ec2-192-0-2-1.compute-1.amazonaws.com", None),
            ("db.eu-west-1.example.com", None),
        ] {
            assert_eq!(region_in_host(host), region, "{host}");
        }
    }
}
