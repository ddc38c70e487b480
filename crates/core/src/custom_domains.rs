//! The rules for accounts' custom domains: who has a host name, and which domains conflict
//! (docs/internals/adr/0065).

use crate::ids::AccountId;

/// The client name of the service that has user pools.
pub const USER_POOLS: &str = "cognitoidentityprovider";

/// A kind of document that holds custom domains.
#[derive(Clone, Copy, Debug)]
pub struct DomainKind {
    /// The kind of the documents.
    pub document: &'static str,
    /// The client name of the service that serves these domains.
    pub service: &'static str,
}

/// All kinds of documents that hold custom domains.
pub const KINDS: [DomainKind; 3] = [
    DomainKind {
        document: "apigateway/domain",
        service: "apigateway",
    },
    DomainKind {
        document: "apigatewayv2/domain",
        service: "apigatewayv2",
    },
    DomainKind {
        document: "cognito/domain",
        service: USER_POOLS,
    },
];

/// The custom domains of all accounts. Names are in lower case, and may start with `*.`.
pub trait DomainIndex {
    /// Returns the account that has exactly this name as a document of `kind`.
    fn domain_owner(&self, kind: &str, name: &str) -> Option<AccountId>;

    /// Returns the accounts that have a document of `kind` whose name ends with `suffix`.
    fn suffix_owners(&self, kind: &str, suffix: &str) -> Vec<AccountId>;
}

/// Returns the service and the account that have a host as a custom domain. An exact name of any
/// service takes precedence over a wildcard.
pub fn find(index: &impl DomainIndex, host: &str) -> Option<(&'static str, AccountId)> {
    // A stored name without a dot is the domain prefix of a user pool.
    let (_, parent) = host.split_once('.')?;
    let exact = |name: &str| {
        let mut kinds = KINDS.iter();
        kinds.find_map(|kind| Some((kind.service, index.domain_owner(kind.document, name)?)))
    };
    exact(host).or_else(|| exact(&format!("*.{parent}")))
}

/// Whether a host is below a custom domain, whose cookies a browser sends to it too.
pub fn is_below_any(index: &impl DomainIndex, host: &str) -> bool {
    let mut parents = host.match_indices('.').map(|(dot, _)| &host[dot + 1..]);
    parents.any(|parent| find(index, parent).is_some())
}

/// Whether another account or another service has a custom domain that conflicts with `name`, which
/// `account` wants as a document of `kind`. A wildcard conflicts with other accounts' names at any
/// depth below it, because DNS sends all those names to the wildcard's address.
pub fn is_taken(index: &impl DomainIndex, account: &AccountId, kind: &str, name: &str) -> bool {
    let wildcard = |(dot, _): (usize, &str)| format!("*{}", &name[dot..]);
    let wildcards: Vec<String> = name.match_indices('.').map(wildcard).collect();
    KINDS.iter().any(|other| {
        let owner_of = |name: &str| index.domain_owner(other.document, name);
        let owner = owner_of(name);
        let is_of_other_service = other.document != kind && owner.is_some();
        let above = wildcards.iter().filter_map(|one| owner_of(one.as_str()));
        let below = name.strip_prefix('*').into_iter();
        let below = below.flat_map(|suffix| index.suffix_owners(other.document, suffix));
        let mut owners = owner.into_iter().chain(above).chain(below);
        is_of_other_service || owners.any(|owner| owner != *account)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: &str = KINDS[0].document;
    const POOL: &str = KINDS[2].document;

    fn blue() -> AccountId {
        "111111111111".parse().unwrap()
    }

    /// An index in which one account has all domains.
    struct BlueDomains;

    const DOMAINS: [(&str, &str); 4] = [
        (REST, "shop.b.test"),
        (REST, "*.any.b.test"),
        (POOL, "login.any.b.test"),
        (POOL, "test"),
    ];

    impl DomainIndex for BlueDomains {
        fn domain_owner(&self, kind: &str, name: &str) -> Option<AccountId> {
            let mut all = DOMAINS.iter();
            all.any(|one| one.0 == kind && one.1 == name).then(blue)
        }

        fn suffix_owners(&self, kind: &str, suffix: &str) -> Vec<AccountId> {
            let all = DOMAINS.iter();
            let found = all.filter(|one| one.0 == kind && one.1.ends_with(suffix));
            found.map(|_| blue()).collect()
        }
    }

    #[test]
    fn an_exact_domain_takes_precedence_over_a_wildcard() {
        for (host, service, is_below) in [
            ("shop.b.test", Some("apigateway"), false),
            ("x.any.b.test", Some("apigateway"), false),
            ("login.any.b.test", Some(USER_POOLS), false),
            ("x.shop.b.test", None, true),
            ("x.y.any.b.test", None, true),
            ("b.test", None, false),
            ("test", None, false),
        ] {
            let expected = service.map(|service| (service, blue()));
            assert_eq!(find(&BlueDomains, host), expected, "{host}");
            assert_eq!(is_below_any(&BlueDomains, host), is_below, "{host}");
        }
    }

    #[test]
    fn a_domain_conflicts_with_other_accounts_and_other_services() {
        let red: AccountId = "222222222222".parse().unwrap();
        for (kind, name, for_red, for_blue) in [
            (REST, "shop.b.test", true, false),
            (POOL, "shop.b.test", true, true),
            (POOL, "x.y.any.b.test", true, false),
            (POOL, "*.b.test", true, false),
            (REST, "*.hop.b.test", false, false),
            (REST, "x.shop.b.test", false, false),
        ] {
            let check = |account: &AccountId| is_taken(&BlueDomains, account, kind, name);
            assert_eq!((check(&red), check(&blue())), (for_red, for_blue), "{name}");
        }
    }
}
