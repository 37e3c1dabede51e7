# walpost without Helm: `kubectl apply -k kubernetes`, better from an overlay of your own, such as
#
#   resources: [../kubernetes]
#   images: [{ name: localhost/walpost, newName: registry.example.com/walpost, newTag: 0.11.0 }]
#   configMapGenerator:
#     - { name: walpost, behavior: merge, files: [shop.json, worker.properties] }
#
# walpost.yaml is the chart's output for values.yaml: `make manifests` regenerates it.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [walpost.yaml]
