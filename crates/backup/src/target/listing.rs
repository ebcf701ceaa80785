//! Removes foreign names from a bucket's listing. A key such as `prod//manual.db` is valid in S3, but `object_store`
//! fails the whole listing for it.

use object_store::path::Path;

/// The elements that list an object or a directory, each with the element that holds its name.
const ENTRIES: [(&str, &str); 4] = [
    ("Contents", "Key"),
    ("CommonPrefixes", "Prefix"),
    ("Blob", "Name"),
    ("BlobPrefix", "Name"),
];

pub(crate) fn is_listing(uri: &http::Uri) -> bool {
    let mut pairs = uri.query().unwrap_or_default().split('&');
    pairs.any(|pair| ["list-type=2", "comp=list"].contains(&pair))
}

pub(crate) fn without_invalid_names(xml: String) -> String {
    ENTRIES.iter().fold(xml, |xml, (entry, name)| {
        let [open, close, open_name] = [format!("<{entry}>"), format!("</{entry}>"), format!("<{name}>")];
        let is_invalid = |element: &str| {
            let name = element.split_once(&open_name).and_then(|(_, rest)| rest.split('<').next());
            name.is_some_and(|name| !quick_xml::escape::unescape(name).is_ok_and(|name| Path::parse(name).is_ok()))
        };
        let mut kept = String::with_capacity(xml.len());
        for part in xml.split_inclusive(&close) {
            let invalid = part.find(&open).filter(|at| is_invalid(&part[*at..]));
            kept += &part[..invalid.unwrap_or(part.len())];
        }
        kept
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_names_that_the_library_rejects_are_removed() {
        let listing = |keys: &[&str], prefixes: &[&str]| {
            let objects = keys
                .iter()
                .map(|key| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>"));
            let dirs = prefixes
                .iter()
                .map(|name| format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"));
            format!("<Result><Prefix>p/</Prefix>{}</Result>", objects.chain(dirs).collect::<String>())
        };
        let all = listing(&["p//a", "p/b&amp;c", "p/./d", "p/&#x1;", "p/e"], &["p//", "p/f/"]);
        assert_eq!(super::without_invalid_names(all), listing(&["p/b&amp;c", "p/e"], &["p/f/"]));
    }
}
