//! Finds the annotations, labels and parameters that ask for a protection which Starling lacks.
//!
//! Kubernetes leaves them to controllers, so no schema lists them. They are recognised by their words.

use serde_json::Value;

use super::services::{self, CONTROLLERS};
use super::workloads::template;
use super::{Resource, entries, items};
use crate::frameworks::json::Bad;

/// An ingress controller's annotation restricts access if its name contains one of these.
const RESTRICTIONS: &str = "auth allow deny whitelist blacklist block source-range cidr \
    security-group middleware plugin snippet filter predicate jwt oidc mtls client-ca client-cert \
    verify-client tls.options limit modsecurity owasp waf access-control traffic-policy";
/// Any other annotation does if its name has one of these words.
const PLAIN_RESTRICTIONS: &str = "auth whitelist allowlist blacklist blocklist denylist";
/// The same as [`RESTRICTIONS`] for the annotations of cloud load balancers.
const BALANCER_RESTRICTIONS: &str = "internal private disable-public allow deny firewall \
    security-group source-range src-range";
/// A class, scheme or type with one of these words is not for every client.
const PRIVATE: &str = "internal private tailscale";
/// The values that turn a restriction off.
const OFF: [&str; 5] = ["", "false", "off", "none", "0"];

/// The next step for an Ingress that has a restriction.
pub const INGRESS_HINT: &str = "install an ingress controller that enforces it and name its \
    IngressClass, or remove it to serve every client";

fn contains_any(text: &str, parts: &str) -> bool {
    parts.split(' ').any(|part| text.contains(part))
}

fn has_any_word(text: &str, words: &str) -> bool {
    text.split(['-', '_', '.', '/']).any(|own| words.split(' ').any(|word| word == own))
}

/// An annotation or parameter. All but its key is in lower case.
struct Setting<'a> {
    key: &'a str,
    prefix: String,
    name: String,
    value: String,
}

impl<'a> Setting<'a> {
    fn all(table: &'a Value) -> impl Iterator<Item = Self> {
        entries(table).map(|(key, value)| {
            let (prefix, name) = key.split_once('/').unwrap_or(("", key.as_str()));
            let value = value.as_str().unwrap_or_default().trim().to_lowercase();
            Self { key, prefix: prefix.to_lowercase(), name: name.to_lowercase(), value }
        })
    }

    fn annotations(object: &'a Value) -> impl Iterator<Item = Self> {
        Self::all(&object["metadata"]["annotations"])
    }

    fn field(&self) -> String {
        format!("metadata.annotations[{}]", self.key)
    }

    fn values(&self) -> impl Iterator<Item = &str> {
        self.value.split(',').map(str::trim)
    }

    /// Whether it is turned off, or is an allow list of all addresses.
    fn admits_all(&self) -> bool {
        OFF.contains(&self.value.as_str())
            || (!contains_any(&self.name, "deny black block internal")
                && self.values().any(|range| range == "0.0.0.0/0"))
    }

    fn is_private_scheme(&self) -> bool {
        has_any_word(&self.name, "scheme type pool") && has_any_word(&self.value, PRIVATE)
    }

    /// Whether it makes an ingress controller turn clients away.
    fn restricts_clients(&self) -> bool {
        // CORS only adds permissions, and the other two serve no requests.
        if self.admits_all()
            || contains_any(&self.name, "cors allow-http")
            || contains_any(&self.prefix, "cert-manager external-dns")
        {
            return false;
        }
        if !CONTROLLERS.iter().any(|controller| self.prefix.contains(controller)) {
            return has_any_word(&self.name, PLAIN_RESTRICTIONS);
        }
        match self.name.as_str() {
            "policy" | "policies" => true,
            "router.entrypoints" => {
                !self.values().any(|name| ["web", "websecure", "http", "https"].contains(&name))
            }
            name => contains_any(name, RESTRICTIONS) || self.is_private_scheme(),
        }
    }

    /// Whether it forbids plain HTTP, also for a host without a certificate.
    fn requires_tls(&self) -> bool {
        match self.name.as_str() {
            "ingress.allow-http" => self.value == "false",
            "force-ssl-redirect" | "force-https" | "redirect-to-https" | "router.tls" => {
                !OFF.contains(&self.value.as_str())
            }
            "router.entrypoints" | "protocols" => {
                self.values().all(|name| ["websecure", "https"].contains(&name))
            }
            _ => false,
        }
    }
}

/// Why the built-in proxy must not serve an Ingress, starting with the field.
pub fn of_ingress(ingress: &Value, has_stored_class: bool) -> Option<String> {
    let is_private = |class: &&str| !has_stored_class && has_any_word(class, PRIVATE);
    if let Some(class) = services::class_of(ingress).filter(is_private) {
        return Some(format!(
            "spec.ingressClassName: the class {class:.64} does not exist, and the built-in proxy is public"
        ));
    }
    first_restriction(Setting::annotations(ingress)).or_else(|| {
        let setting = Setting::annotations(ingress).find(Setting::requires_tls)?;
        let plain =
            services::routes(ingress).ok()?.into_iter().find(|rule| rule.route.tls.is_none())?;
        Some(format!(
            "{}: it requires TLS, but spec.tls lacks {}",
            setting.field(),
            plain.route.host
        ))
    })
}

/// The same for the Service behind an Ingress, whose annotations HAProxy and Kong also read.
pub fn of_backend(service: &Value) -> Option<String> {
    let all = Setting::annotations(service);
    first_restriction(all.filter(|setting| contains_any(&setting.prefix, "haproxy konghq")))
}

fn first_restriction<'a>(mut all: impl Iterator<Item = Setting<'a>>) -> Option<String> {
    let setting = all.find(Setting::restricts_clients)?;
    Some(format!("{}: the built-in proxy cannot enforce this restriction", setting.field()))
}

/// Refuses an object of another kind than Ingress that asks for such a protection.
pub(super) fn check(resource: Resource, object: &Value) -> Result<(), Bad> {
    let refusal = match resource {
        Resource::Service if object["spec"]["type"] == "LoadBalancer" => of_balancer(object),
        Resource::Namespace => of_namespace(object),
        Resource::StorageClass => of_storage_class(object),
        Resource::Claim => of_claim(object),
        // Its StatefulSet was checked, or is older than the check.
        Resource::Pod if is_of_stateful_set(object) => None,
        _ if resource.is_workload() || resource == Resource::StatefulSet => {
            of_pod(template(object))
        }
        _ => None,
    };
    refusal.map_or(Ok(()), |why| Err(Bad::Invalid(why)))
}

fn is_of_stateful_set(pod: &Value) -> bool {
    items(&pod["metadata"]["ownerReferences"]).any(|owner| owner["kind"] == "StatefulSet")
}

fn of_balancer(service: &Value) -> Option<String> {
    let restricts = |setting: &Setting<'_>| {
        contains_any(
            &setting.key.to_lowercase(),
            "load-balancer loadbalancer azure- cilium metallb",
        ) && !contains_any(&setting.name, "shared-ip use-private disable-private")
            && !setting.admits_all()
            && (contains_any(&setting.name, BALANCER_RESTRICTIONS) || setting.is_private_scheme())
    };
    let class = service["spec"]["loadBalancerClass"].as_str().unwrap_or_default();
    let field = if has_any_word(class, PRIVATE) {
        "spec.loadBalancerClass".to_owned()
    } else {
        Setting::annotations(service).find(restricts)?.field()
    };
    Some(format!(
        "{field}: Starling cannot enforce this restriction; remove it, and use the type ClusterIP or a \
         NetworkPolicy with an ipBlock"
    ))
}

fn of_namespace(namespace: &Value) -> Option<String> {
    const LABEL: &str = "pod-security.kubernetes.io/enforce";
    let level = namespace["metadata"]["labels"][LABEL].as_str()?;
    (level != "privileged").then(|| {
        format!(
            "metadata.labels[{LABEL}]: Starling does not enforce Pod Security Standards; remove the \
             label, and limit the namespace with `starling namespace set`"
        )
    })
}

fn of_storage_class(class: &Value) -> Option<String> {
    let encrypts = |setting: &Setting<'_>| {
        contains_any(&setting.name, "encrypt kms") && !OFF.contains(&setting.value.as_str())
    };
    if let Some(setting) = Setting::all(&class["parameters"]).find(encrypts) {
        return Some(format!(
            "parameters.{}: Starling does not encrypt volumes; remove it, and encrypt the nodes' disks",
            setting.key
        ));
    }
    if items(&class["allowedTopologies"]).next().is_some() {
        let why = "Starling cannot limit the nodes of a class; remove it, and give the pods a nodeSelector";
        return Some(format!("allowedTopologies: {why}"));
    }
    let mut options = items(&class["mountOptions"]).filter_map(Value::as_str);
    let option = options.find(|option| ["ro", "noexec"].contains(option))?;
    Some(format!("mountOptions: Starling cannot enforce {option} for a class; remove it"))
}

fn of_claim(claim: &Value) -> Option<String> {
    let why = "Starling cannot limit a claim to one pod; use ReadWriteOnce";
    items(&claim["spec"]["accessModes"])
        .any(|mode| mode == "ReadWriteOncePod")
        .then(|| format!("spec.accessModes: {why}"))
}

fn of_pod(pod: &Value) -> Option<String> {
    let setting = Setting::annotations(pod).find(|setting| {
        contains_any(&setting.prefix, "apparmor.security. seccomp.security.")
            && setting.value.starts_with("localhost/")
    })?;
    Some(format!(
        "{}: a node's own profiles are not supported; use runtime/default",
        setting.field()
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `text` is `KEY=VALUE`.
    fn annotated(text: &str, spec: Value) -> Value {
        let (key, value) = text.split_once('=').expect("a pair");
        json!({ "metadata": { "annotations": { key: value } }, "spec": spec })
    }

    fn ingress(annotation: &str) -> Value {
        let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
        let paths = json!([{ "path": "/", "backend": backend }]);
        annotated(
            annotation,
            json!({ "rules": [{ "host": "a.test", "http": { "paths": paths } }] }),
        )
    }

    #[test]
    fn the_restrictions_of_common_controllers_are_found() {
        for annotation in [
            "nginx.ingress.kubernetes.io/auth-url=https://login.test",
            "nginx.ingress.kubernetes.io/auth-tls-secret=default/ca",
            "nginx.ingress.kubernetes.io/whitelist-source-range=10.0.0.0/8",
            "nginx.ingress.kubernetes.io/denylist-source-range=0.0.0.0/0",
            "nginx.ingress.kubernetes.io/server-snippet=deny all;",
            "nginx.ingress.kubernetes.io/limit-rps=5",
            "nginx.org/basic-auth-secret=admins",
            "traefik.ingress.kubernetes.io/router.middlewares=login@file",
            "traefik.ingress.kubernetes.io/router.tls.options=mtls@file",
            "traefik.ingress.kubernetes.io/router.entrypoints=lan",
            "haproxy.org/allow-list=10.0.0.0/8",
            "konghq.com/plugins=key",
            "alb.ingress.kubernetes.io/scheme=internal",
            "ingress.pomerium.io/policy=[]",
            "higress.io/whitelist-source-range=10.0.0.0/8",
        ] {
            assert!(of_ingress(&ingress(annotation), true).is_some(), "{annotation}");
        }
    }

    #[test]
    fn annotations_that_restrict_nothing_are_accepted() {
        for annotation in [
            "nginx.ingress.kubernetes.io/whitelist-source-range=0.0.0.0/0, ::/0",
            "nginx.ingress.kubernetes.io/cors-allow-origin=https://a.test",
            "nginx.ingress.kubernetes.io/enable-global-auth=false",
            "nginx.ingress.kubernetes.io/proxy-body-size=1g",
            "nginx.ingress.kubernetes.io/ssl-redirect=true",
            "traefik.ingress.kubernetes.io/router.entrypoints=web,websecure",
            "kubernetes.io/ingress.allow-http=true",
            "alb.ingress.kubernetes.io/scheme=internet-facing",
            "cert-manager.io/cluster-issuer=letsencrypt",
            "example.com/author=ann",
        ] {
            assert_eq!(of_ingress(&ingress(annotation), true), None, "{annotation}");
        }
    }

    #[test]
    fn a_demand_for_tls_is_met_by_a_certificate() {
        for annotation in [
            "nginx.ingress.kubernetes.io/force-ssl-redirect=true",
            "traefik.ingress.kubernetes.io/router.entrypoints=websecure",
            "kubernetes.io/ingress.allow-http=false",
        ] {
            let mut object = ingress(annotation);
            assert!(of_ingress(&object, true).is_some(), "{annotation}");
            object["spec"]["tls"] = json!([{ "hosts": ["a.test"] }]);
            assert_eq!(of_ingress(&object, true), None, "{annotation}");
        }
    }

    #[test]
    fn a_private_class_must_exist() {
        let object = ingress("kubernetes.io/ingress.class=nginx-internal");
        assert_eq!(
            [false, true].map(|exists| of_ingress(&object, exists).is_some()),
            [true, false]
        );
    }

    #[test]
    fn other_kinds_are_refused_only_for_what_is_not_enforced() {
        let balancer = |text: &str| annotated(text, json!({ "type": "LoadBalancer" }));
        let level = |level: &str| json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": level } } });
        let class = |value: &str| json!({ "parameters": { "encrypted": value } });
        let pods = |profile: &str| {
            let text = format!("container.apparmor.security.beta.kubernetes.io/main={profile}");
            json!({ "spec": { "template": annotated(&text, json!({})) } })
        };
        let claim = |mode: &str| json!({ "spec": { "accessModes": [mode] } });
        for (resource, refused, accepted) in [
            (
                Resource::Service,
                balancer("metallb.io/address-pool=internal"),
                balancer("metallb.io/address-pool=default"),
            ),
            (Resource::Claim, claim("ReadWriteOncePod"), claim("ReadWriteOnce")),
            (
                Resource::StorageClass,
                json!({ "allowedTopologies": [{}] }),
                json!({ "allowedTopologies": [] }),
            ),
            (
                Resource::Service,
                balancer("service.beta.kubernetes.io/azure-load-balancer-internal=true"),
                balancer("service.beta.kubernetes.io/aws-load-balancer-type=nlb"),
            ),
            (
                Resource::Service,
                balancer("networking.gke.io/load-balancer-type=Internal"),
                balancer("metallb.universe.tf/allow-shared-ip=dns"),
            ),
            (Resource::Namespace, level("restricted"), level("privileged")),
            (Resource::StorageClass, class("true"), class("false")),
            (Resource::Deployment, pods("localhost/strict"), pods("runtime/default")),
        ] {
            assert!(check(resource, &refused).is_err(), "{refused}");
            assert_eq!(check(resource, &accepted), Ok(()));
        }
    }
}
